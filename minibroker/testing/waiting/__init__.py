"""The basis of all waits: timeouts, and checks of whether threads and sockets are idle."""

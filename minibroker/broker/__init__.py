"""The embeddable `Broker`, and the process that serves a shared data directory."""

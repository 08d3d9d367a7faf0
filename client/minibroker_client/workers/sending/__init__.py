"""The caller's side: `client` has the public class, which uses `calls` and `sender`."""

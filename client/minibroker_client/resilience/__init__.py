"""Recovery from connection loss: retries, failover, topology recovery and publish buffering."""

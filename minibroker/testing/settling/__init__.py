"""Makes `settle`, queries and the clock wait for clients and for pending faults."""

"""The encoding, decoding and publishing of the messages that carry jobs and replies."""

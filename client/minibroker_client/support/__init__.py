"""Small internal helpers that the blocking client, the asyncio client and the backends share."""

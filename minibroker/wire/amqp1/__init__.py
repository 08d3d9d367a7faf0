"""AMQP 1.0 as bytes: `values` are its types, `records` its lists with a name, `frames` and
`sections` what both stand in.

Nothing here knows what a record asks for.
"""

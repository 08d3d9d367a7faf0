"""The AMQP 1.0 codec. It implements the encoding only, not the protocol's behaviour.

`values` covers the type system, `records` the composite types, `frames` the framing, and `sections`
the message format.
"""

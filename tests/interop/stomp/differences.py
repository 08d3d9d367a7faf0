"""MiniBroker's intended differences from RabbitMQ 4.2's STOMP plugins.

These differences have no marked lines in the conversations:

- The `server` header names MiniBroker.
- A WebSocket message that is not valid UTF-8 is binary. RabbitMQ sends it as text, which makes a
  browser disconnect.
- A web page from a foreign origin counts as a remote client, so it cannot log in as `guest`.
  Otherwise any site that a developer visits could use the broker on that machine.
- Headers and transactions have size limits, so that one client cannot exhaust the memory.
"""

DIFFERENCES = {
    "failed-receipt": "A frame that fails gets no RECEIPT, which would report a false success.",
    "silent-close": "An ERROR frame names the cause where RabbitMQ only closes the socket.",
    "error-text": (
        "An ERROR names the invalid header and its value, where RabbitMQ's has only 'Processing "
        "error' or an Erlang term. The text of an AMQP error always starts with its name."
    ),
    "out-of-range": (
        "A name or number that AMQP cannot represent is rejected, and the connection stays open. "
        "RabbitMQ accepts most of them."
    ),
    "outstanding-receipts": "DISCONNECT waits for earlier receipts. RabbitMQ drops them.",
    "foreign-ack": (
        "An ACK with another connection's token is rejected. RabbitMQ acknowledges the message "
        "that has the same number on this connection, which loses that message."
    ),
    "ack-token": (
        "Every subscription id gives a valid ack token. RabbitMQ does not escape the token, and "
        "rejects it if the id contains `@@`."
    ),
    "repeated-begin": "A repeated BEGIN is rejected. RabbitMQ silently discards the transaction.",
    "stream-properties": (
        "A stream delivers properties as they were published. RabbitMQ's adds a delivery mode."
    ),
}
"""The reason for each name that marks lines of the conversations."""

# Sends a request to an AMQP client and a message to an MQTT client, and prints their answers.
require "json"
require "stomp"

port, vhost = ARGV
body = (0..255).to_a.pack("C*")
client = Stomp::Connection.new(
  hosts: [{ host: "127.0.0.1", port: port.to_i, login: "guest", passcode: "guest" }],
  connect_headers: { "accept-version" => "1.2", "host" => vhost },
  reliable: false
)

headers = { "reply-to" => "/temp-queue/r", "correlation-id" => "7", "note" => "a:b" }
client.publish("/queue/requests", body, headers.merge("persistent" => true))
reply = client.receive

client.subscribe("/topic/mqtt.out", id: "s", ack: "client")
client.publish("/topic/mqtt.in", body)
answer = client.receive
client.ack(answer.headers["ack"])
client.disconnect(receipt: "end")
raise client.disconnect_receipt.to_s unless client.disconnect_receipt.command == "RECEIPT"

puts JSON.generate(
  version: client.protocol,
  amqp: { body: reply.body.bytes, correlation: reply.headers["correlation-id"],
          note: reply.headers["note"] },
  mqtt: { body: answer.body.bytes, destination: answer.headers["destination"] }
)

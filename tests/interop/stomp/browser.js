// Sends a request to an AMQP client and a message to an MQTT client, and returns their answers.

function report(result) {
  window.result = result
}

async function converse(brokerURL, host, bytes) {
  const binaryBody = new Uint8Array(bytes)
  const client = new StompJs.Client({
    brokerURL,
    connectHeaders: { host, login: "guest", passcode: "guest" },
    heartbeatOutgoing: 200000,
    heartbeatIncoming: 300000,
    reconnectDelay: 0,
    onStompError: (frame) => report(frame.body),
    onWebSocketClose: (event) => report(`closed with ${event.code}`),
  })
  const connected = await new Promise((resolve) => {
    client.onConnect = resolve
    client.activate()
  })

  const reply = await new Promise((resolve) => {
    client.onUnhandledMessage = resolve // a temporary queue has no SUBSCRIBE
    const headers = { "reply-to": "/temp-queue/r", "correlation-id": "7", note: "a:é\nb" }
    client.publish({ destination: "/queue/requests", binaryBody, headers })
  })

  const answer = await new Promise((resolve) => {
    client.subscribe("/topic/mqtt.out", resolve, { ack: "client" })
    client.publish({ destination: "/topic/mqtt.in", binaryBody })
  })
  await new Promise((resolve) => {
    client.watchForReceipt("acked", resolve)
    answer.ack({ receipt: "acked" })
  })

  const { "correlation-id": correlation, note } = reply.headers
  return {
    subprotocol: client.webSocket.protocol,
    heartbeat: connected.headers["heart-beat"],
    amqp: { body: [...reply.binaryBody], correlation, note },
    mqtt: { body: [...answer.binaryBody], destination: answer.headers.destination },
  }
}

// Publishes and consumes with the AMQP 1.0 client rhea, and prints the results as JSON.
"use strict";

const rhea = require("rhea");

const { hostname, port } = new URL(process.argv[2]);
const container = rhea.create_container();
const seen = { accepted: 0, released: 0, bodies: [], refused: null };
const messages = 20;
let sender;
let lost;

container.on("connection_open", (context) => {
    sender = context.connection.open_sender("/queues/q%201");
    lost = context.connection.open_sender("/exchanges/amq.direct/nobody");
    // RabbitMQ ends the session if it receives credit for a rejected link.
    context.connection.open_receiver({ source: "/queues/none", credit_window: 0 });
});
container.on("receiver_error", (context) => {
    seen.refused = context.receiver.error.condition;
});
container.on("sendable", (context) => {
    if (context.sender === lost) {
        lost.send({ body: "lost" });
        lost = null;
    } else if (sender) {
        for (let number = 0; number < messages; number += 1) {
            sender.send({ message_id: number, body: `body ${number}` });
        }
        sender = null;
    }
});
container.on("released", () => {
    seen.released += 1;
});
container.on("accepted", (context) => {
    seen.accepted += 1;
    if (seen.accepted === messages) {
        context.connection.open_receiver({ source: "/queues/q%201", credit_window: 3 });
    }
});
container.on("message", (context) => {
    seen.bodies.push(context.message.body);
    if (seen.bodies.length === messages) {
        context.connection.close();
    }
});
container.on("connection_close", () => {
    console.log(JSON.stringify(seen));
});
container.connect({ host: hostname, port, username: "guest", password: "guest", reconnect: false });

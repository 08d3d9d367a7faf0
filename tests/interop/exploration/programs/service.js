// Charges each order once. The variable BUG selects a mistake.
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const amqp = require('amqplib');

const bug = process.env.BUG;
const seen = new Set();

async function charge(order) {
  await sleep(200); // the call to the payment provider
  const ledger = fs.existsSync('ledger') ? fs.readFileSync('ledger', 'utf8').split('\n') : [];
  if (bug === 'memory' ? seen.has(order) : ledger.includes(order)) return;
  seen.add(order);
  fs.appendFileSync('ledger', `${order}\n`);
}

async function serve() {
  const connection = await amqp.connect(process.env.AMQP_URL);
  const closed = new Promise((resolve) => connection.on('error', () => {}).on('close', resolve));
  const channel = await connection.createChannel();
  await channel.assertQueue('orders', { durable: true });
  await channel.consume('orders', async (message) => {
    if (bug === 'early-ack') channel.ack(message);
    await charge(message.content.toString());
    try {
      if (bug !== 'early-ack') channel.ack(message);
    } catch (error) {
      console.error(`the order will be redelivered: ${error.message}`);
    }
  });
  await closed;
}

(async () => {
  do {
    await serve().catch((error) => console.error(error.message));
    await sleep(100);
  } while (bug !== 'no-reconnect');
})();

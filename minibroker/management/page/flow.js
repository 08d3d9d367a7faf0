// Tracks how each queue's counters change, to detect traffic, growth and stalled consumers.

const RECENT = 2500; // milliseconds for which a queue counts as active after a change
const LONG = 30000; // milliseconds without an ack before a warning is shown

export class Flow {
  constructor() {
    this.queues = new Map();
    this.unrouted = null;
    this.lostAt = -Infinity;
  }

  // Records the current counters from the API's queue list.
  look(queues, now) {
    const seen = new Map();
    for (const queue of queues) {
      const id = `${queue.vhost}/${queue.name}`;
      const messages = queue.messages ?? 0;
      const stats = queue.message_stats ?? {};
      const known = this.queues.get(id);
      const fresh = {
        messages,
        publish: stats.publish ?? 0,
        deliver: stats.deliver_get ?? 0,
        ack: stats.ack ?? 0,
        cameAt: known?.cameAt ?? -Infinity,
        wentAt: known?.wentAt ?? -Infinity,
        heldSince: known?.heldSince ?? now,
        grewFrom: known?.grewFrom ?? messages,
      };
      if (known) {
        if (fresh.publish > known.publish) fresh.cameAt = now;
        if (fresh.deliver > known.deliver) fresh.wentAt = now;
        if (fresh.ack > known.ack || !queue.messages_unacknowledged) fresh.heldSince = now;
        if (messages < known.messages) fresh.grewFrom = messages;
      }
      seen.set(id, fresh);
    }
    this.queues = seen;
  }

  of(queue) {
    return this.queues.get(`${queue.vhost}/${queue.name}`);
  }

  comesTo(queue, now) {
    return now - (this.of(queue)?.cameAt ?? -Infinity) < RECENT;
  }

  leaves(queue, now) {
    return now - (this.of(queue)?.wentAt ?? -Infinity) < RECENT;
  }

  grew(queue) {
    const known = this.of(queue);
    return known ? known.messages - known.grewFrom : 0;
  }

  holdsFor(queue, now) {
    const held = queue.messages_unacknowledged ? now - (this.of(queue)?.heldSince ?? now) : 0;
    return held > LONG ? held : 0;
  }
}

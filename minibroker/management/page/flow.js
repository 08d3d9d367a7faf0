// Tracks how each queue's counters change, to detect traffic, growth and stalled consumers.

const RECENT = 2500; // milliseconds for which a queue counts as active after a change
const STALL_THRESHOLD = 30000; // milliseconds without an ack before a warning is shown

export class Flow {
  constructor() {
    this.queues = new Map();
    this.unrouted = null;
    this.lostAt = -Infinity;
  }

  // Records the current counters from the API's queue list.
  update(queues, now) {
    const seen = new Map();
    for (const queue of queues) {
      const id = `${queue.vhost}/${queue.name}`;
      const messages = queue.messages ?? 0;
      const stats = queue.message_stats ?? {};
      const previous = this.queues.get(id);
      const current = {
        messages,
        publish: stats.publish ?? 0,
        deliver: stats.deliver_get ?? 0,
        ack: stats.ack ?? 0,
        publishedAt: previous?.publishedAt ?? -Infinity,
        deliveredAt: previous?.deliveredAt ?? -Infinity,
        unackedSince: previous?.unackedSince ?? now,
        baseline: previous?.baseline ?? messages,
      };
      if (previous) {
        if (current.publish > previous.publish) current.publishedAt = now;
        if (current.deliver > previous.deliver) current.deliveredAt = now;
        if (current.ack > previous.ack || !queue.messages_unacknowledged) current.unackedSince = now;
        if (messages < previous.messages) current.baseline = messages;
      }
      seen.set(id, current);
    }
    this.queues = seen;
  }

  of(queue) {
    return this.queues.get(`${queue.vhost}/${queue.name}`);
  }

  isReceiving(queue, now) {
    return now - (this.of(queue)?.publishedAt ?? -Infinity) < RECENT;
  }

  isDelivering(queue, now) {
    return now - (this.of(queue)?.deliveredAt ?? -Infinity) < RECENT;
  }

  growth(queue) {
    const previous = this.of(queue);
    return previous ? previous.messages - previous.baseline : 0;
  }

  stalledFor(queue, now) {
    const held = queue.messages_unacknowledged ? now - (this.of(queue)?.unackedSince ?? now) : 0;
    return held > STALL_THRESHOLD ? held : 0;
  }
}

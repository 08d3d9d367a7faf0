// Tracks how each queue's counters change, to detect traffic, growth and stalled consumers.

const RECENT = 2500; // milliseconds for which a queue counts as receiving after a publish
const STALL_THRESHOLD = 30000; // milliseconds without progress before a warning is shown

export class Flow {
  constructor() {
    this.queues = new Map();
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
        settled: (stats.deliver_get ?? 0) - (queue.messages_unacknowledged ?? 0), // includes rejections
        publishedAt: previous?.publishedAt ?? -Infinity,
        deliveredAt: previous?.deliveredAt ?? -Infinity,
        unackedSince: previous?.unackedSince ?? now,
        baseline: previous?.baseline ?? messages,
      };
      if (previous) {
        if (current.publish > previous.publish) current.publishedAt = now;
        if (current.deliver > previous.deliver) current.deliveredAt = now;
        // Unchanged responses are not sent again, so the previous reading may be old.
        if (current.settled > previous.settled || previous.deliver === previous.settled) current.unackedSince = now;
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
    return now - this.of(queue).publishedAt < RECENT;
  }

  // Returns whether messages were delivered recently. Without a consumer, a client polls with basic.get.
  isBeingRead(queue, now) {
    return now - this.of(queue).deliveredAt < STALL_THRESHOLD;
  }

  isGrowing(queue) {
    return this.of(queue).messages > this.of(queue).baseline;
  }

  // Returns for how many milliseconds no delivery has been settled, or 0 if that is too short to report.
  stalledFor(queue, now) {
    const held = queue.messages_unacknowledged ? now - this.of(queue).unackedSince : 0;
    return held > STALL_THRESHOLD ? held : 0;
  }
}

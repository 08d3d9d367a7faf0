import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Delivery;
import java.io.IOException;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** Buffers a consumer's deliveries in order. */
final class Deliveries {
    private static final int TIMEOUT = 60;
    private final BlockingQueue<Delivery> buffered = new LinkedBlockingQueue<>();

    Deliveries(Channel channel, String queue, boolean autoAck) throws IOException {
        channel.basicConsume(queue, autoAck, (tag, delivery) -> buffered.add(delivery), tag -> {});
    }

    Delivery next() throws InterruptedException {
        Delivery delivery = buffered.poll(TIMEOUT, TimeUnit.SECONDS);
        if (delivery == null) {
            throw new IllegalStateException("timed out waiting for a delivery");
        }
        return delivery;
    }

    static String text(Delivery delivery) {
        return new String(delivery.getBody());
    }

    static long tag(Delivery delivery) {
        return delivery.getEnvelope().getDeliveryTag();
    }
}

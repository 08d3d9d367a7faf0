# Replace `image: rabbitmq:management` in your own service with this `build` section. Keep your
# environment, the files mounted in /etc/rabbitmq, the volume and the health check.
services:
  rabbitmq:
    build:
      context: ../..
      dockerfile: examples/docker/Dockerfile
    environment:
      RABBITMQ_DEFAULT_USER: app
      RABBITMQ_DEFAULT_PASS: secret
      RABBITMQ_DEFAULT_VHOST: orders
    ports:
      - "127.0.0.1:5672:5672"
      - "127.0.0.1:15672:15672"
    volumes:
      - broker:/var/lib/rabbitmq
    healthcheck:
      test: ["CMD", "rabbitmq-diagnostics", "-q", "ping"]
      interval: 5s
volumes:
  broker:

# A replacement for rabbitmq:management with the same ports, environment, files and tools.
# From the root of the repository: docker build -f examples/docker/Dockerfile -t minibroker .
FROM python:3.14-slim
COPY pyproject.toml README.md LICENSE /src/
COPY minibroker /src/minibroker
COPY client /src/client
RUN pip install --no-cache-dir '/src[management,speed]'
RUN mkdir -p /etc/rabbitmq/conf.d && mkdir -m 1777 /var/lib/rabbitmq /var/lib/rabbitmq/mnesia
# With this link, a volume at either of those two directories contains the data.
RUN ln -s mnesia/minibroker /var/lib/rabbitmq/minibroker
# These defaults are not MINIBROKER_* variables, which would override the mounted files.
RUN echo 'loopback_users.guest = false' > /etc/rabbitmq/conf.d/10-defaults.conf
ENV RABBITMQ_NODE_IP_ADDRESS=auto RABBITMQ_ENABLED_PLUGINS_FILE=/etc/rabbitmq/enabled_plugins
ENV MINIBROKER_CONFIG=/etc/rabbitmq MINIBROKER_DATA=/var/lib/rabbitmq/minibroker
# rabbitmqctl and the other tools. Only root and the broker's user can use them.
ENV MINIBROKER_CTL_DIR=/var/lib/rabbitmq/ctl
RUN python -m minibroker.cli.rabbitmq_tools /usr/local/bin --ctl-dir "$MINIBROKER_CTL_DIR"
# Like RabbitMQ's image, this lets the broker's user run `rabbitmq-plugins enable`.
RUN chmod 1777 /etc/rabbitmq
VOLUME /var/lib/rabbitmq
EXPOSE 1883 5672 15672 15675 15692
# The script starts as root to take ownership of the volume, and runs the broker as user 999.
COPY examples/docker/docker-entrypoint.sh /usr/local/bin/
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["rabbitmq-server"]

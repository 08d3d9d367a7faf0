# A replacement for rabbitmq:management with the same ports, environment, files and health check.
# From the root of the repository: docker build -f examples/docker/Dockerfile -t minibroker .
FROM python:3.13-slim
COPY pyproject.toml README.md LICENSE /src/
COPY minibroker /src/minibroker
COPY client /src/client
RUN pip install --no-cache-dir '/src[management,speed]'
COPY examples/docker/rabbitmq-diagnostics /usr/local/bin/rabbitmq-diagnostics
RUN mkdir -p /etc/rabbitmq/conf.d && mkdir -m 1777 /var/lib/rabbitmq
# These defaults are not MINIBROKER_* variables, which would override the mounted files.
RUN echo 'loopback_users.guest = false' > /etc/rabbitmq/conf.d/10-defaults.conf
ENV RABBITMQ_NODE_IP_ADDRESS=auto
ENV MINIBROKER_CONFIG=/etc/rabbitmq MINIBROKER_DATA=/var/lib/rabbitmq/minibroker
VOLUME /var/lib/rabbitmq
EXPOSE 5672 15672 15692
USER 999
CMD ["minibroker", "serve"]

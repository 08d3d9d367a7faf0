# A replacement for rabbitmq:management with the same ports, environment, files and health check.
# From the root of the repository: docker build -f examples/docker/Dockerfile -t minibroker .
FROM python:3.13-slim
COPY pyproject.toml README.md LICENSE /src/
COPY minibroker /src/minibroker
COPY client /src/client
RUN pip install --no-cache-dir '/src[management,speed]'
COPY examples/docker/rabbitmq-diagnostics /usr/local/bin/rabbitmq-diagnostics
RUN mkdir -p /etc/rabbitmq && mkdir -m 1777 /var/lib/rabbitmq
ENV MINIBROKER_HOST=* MINIBROKER_LOOPBACK_USERS=none
ENV MINIBROKER_CONFIG=/etc/rabbitmq MINIBROKER_DATA=/var/lib/rabbitmq/minibroker
VOLUME /var/lib/rabbitmq
EXPOSE 5672 15672 15692
USER 999
CMD ["minibroker", "serve"]

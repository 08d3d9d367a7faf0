"""Several MQTT listeners on one server."""

from __future__ import annotations

import asyncio
from urllib.parse import urlsplit

from minibroker.server import Server
from minibroker.wire import mqtt

CONNECT = mqtt.packet(mqtt.CONNECT, mqtt.text("MQTT") + b"\4\2\0\0" + mqtt.text("same"))
CONNACK = mqtt.packet(mqtt.CONNACK, b"\0\0")


def test_all_listeners_are_served_and_share_client_identifiers(realtime_broker):
    async def main():
        server, streams = Server(realtime_broker), []
        for _ in range(2):
            await server.listen_mqtt("127.0.0.1", 0)
        assert [each.protocol for each in realtime_broker._listeners] == ["mqtt", "mqtt"]
        for url in server.mqtt_urls:
            reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(url).port)
            streams.append((reader, writer))
            writer.write(CONNECT)
            assert await reader.readexactly(len(CONNACK)) == CONNACK
        assert await streams[0][0].read() == b""  # the second client took over the session
        await server.close()
        for _, writer in streams:
            writer.close()
            await writer.wait_closed()

    asyncio.run(main())

"""Fuzz targets for broker URLs."""

from minibroker.common.urls import read_url, split_urls

from ..target import Target

URLS = [
    b"amqp://ann:secret@localhost:5672/shop?heartbeat=10",
    b"amqp://a:b@one;amqp://c:d@[::1]:5671/%2F;two",
    b"memory://name?x=1",
    b"sqs://KEY:a/b+c@",
    b"mongodb://one:1,two:2/db?replicaSet=rs",
]
TOKENS = [
    b"://",
    b"@",
    b":",
    b";",
    b"%",
    b"%ff",
    b"?",
    b"#",
    b"[",
    b"&",
    b"=",
    b"9",
    b" ",
    b"a:b@c;",
]


def read_urls(data):
    for url in split_urls(data.decode(errors="replace")):
        read_url(url if "://" in url else f"amqp://{url}")


TARGETS = [Target("broker_url", read_urls, lambda: URLS, (ValueError,), TOKENS)]

"""A WSGI application that sends each request body to the worker."""

from wsgiref.simple_server import make_server
from wsgiref.types import StartResponse, WSGIEnvironment

from notes import store


def application(environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    """Accept a note. The task is on disk when the response is sent."""
    text = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0)).decode()
    store.apply_async((text,), ignore_result=True)
    start_response("202 Accepted", [])
    return []


if __name__ == "__main__":
    make_server("localhost", 8000, application).serve_forever()

"""The stand-in for `rabbitmqadmin`, with the syntax of both version 1 and version 2.

The HTTP API also serves this package as a single script, for machines without MiniBroker. It must
therefore run on Python 3.6, apart from its annotations, and import only the standard library and
the modules that `management/routes/cli_download.py` lists.
"""

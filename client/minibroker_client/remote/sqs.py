"""The released path of the SQS transport, which programs may pass to `register`."""

from __future__ import annotations

from ..backends.sqs import FEATURES, SQSDriver, transport

__all__ = ["FEATURES", "SQSDriver", "transport"]

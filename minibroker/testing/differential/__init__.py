"""The same programs on two brokers: what clients see must be equal.

A program is data (`program`) that a generator makes from a seed (`generate`); it is performed on
each broker (`execute`), as a client. `comparison` does that for many programs; one that shows a
difference is cut down to the operations that are needed for it (`shrinking`).
"""

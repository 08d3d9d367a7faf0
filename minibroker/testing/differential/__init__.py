"""Differential testing: run the same programs on two brokers and compare the client-side results.

A program is plain data (`program`), generated from a seed (`generate`) and run on each broker by an
AMQP client (`execute`). `comparison` does this for many programs. A program that shows a difference
is reduced to the operations needed to reproduce it (`comparison.shrink`).
"""

"""Assertion helper for the paho-mqtt scenarios that reports both values on failure."""


def equal(actual, expected):
    assert actual == expected, f"expected {expected!r}, got {actual!r}"

"""Checks that a consumer can continue after its sockets were replaced."""

from ..drivers import bodies, lease, put


def hold_messages(driver):
    """Leave a driver with unreported acks, and return two more of its leases."""
    put(driver, *[b"acked"] * 4, b"held")
    leased = lease(driver)
    assert [driver.write_ack([each]) for each in leased[:3]] == [[]] * 3
    return leased[3:]


def assert_continues(driver, held):
    """Check that a driver can settle the leases from `hold_messages`, publish and consume."""
    assert driver.write_ack(held[:1]) == []
    assert driver.renew(held[1:]) == []
    driver.nack(held[1:])
    put(driver, b"new")
    leased = lease(driver)
    assert bodies(leased) == [b"held", b"new"]
    assert driver.ack(leased) == []
    driver.abandon()
    assert driver.size("q") == 0

"""Figures that the broker does not keep itself: rates, sizes of bodies, the process's usage."""

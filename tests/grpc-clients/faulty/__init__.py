"""Tests that share a cluster whose brokers they suspend, stop and kill.

They run in the order of their files and lines, and the last one leaves a broker dead.
"""

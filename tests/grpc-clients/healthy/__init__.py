"""Tests that share a cluster with the default limits and without faults."""

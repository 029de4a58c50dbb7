"""Tests that share one server with TLS, users and ACLs."""

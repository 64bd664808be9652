"""Load generators and the systems under test."""

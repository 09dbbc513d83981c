"""Enrolment of new networks."""

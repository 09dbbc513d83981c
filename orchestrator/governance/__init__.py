"""Consortium governance: council actions, enrolment of networks, membership and task drafts."""

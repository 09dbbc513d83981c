"""What people say about a task or a fault: a refusal, an explanation, a ruling."""

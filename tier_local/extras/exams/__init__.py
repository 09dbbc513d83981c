"""Public medical exams for a trained language model."""

"""What final rounds ended with: lineage, cards and evaluations."""

"""Which of several workers acts."""

"""One folder or module per outside thing. Services reach them only through ports of the domain."""

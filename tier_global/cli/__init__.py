"""`collegium node`: the commands of a node's operator."""

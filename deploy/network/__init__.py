"""``collegium node`` and ``collegium hospital``: set up and run the machines of a hospital network."""

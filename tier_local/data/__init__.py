"""From the files that people have to the two files that a hospital's trainer reads.

``row_files`` reads rows out of files, ``layouts`` makes records of rows, ``check`` asks the trainer's own
code about each, ``split`` says which are held out. ``drafts`` writes a task that fits model and data.
"""

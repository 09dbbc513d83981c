"""One reader for each file format. `row_files` chooses among them, and gives their cells one meaning."""

"""One function for each model: it exports into a folder, and returns requests with the library's results."""

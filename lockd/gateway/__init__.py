"""The HTTP front end. It serves the JSON API, the web console, the metrics and the health probes."""

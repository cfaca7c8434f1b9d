"""Where WordPress is in the cluster of a built target."""

NAMESPACE = "default"
NAME = "wordpress"
LABELS = {"app": "wordpress", "tier": "frontend"}
SELECTOR = ",".join(f"{key}={value}" for key, value in LABELS.items())
# A page that needs PHP and the shared files, but no database: replicas stay Ready while the database is down.
PROBE_PATH = "/wp-includes/version.php"

"""`haproof init`: writes the environment file of a new site."""

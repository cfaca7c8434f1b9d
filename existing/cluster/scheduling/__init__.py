"""Moves the Pods of lost nodes as the controllers, the API's admission and kube-scheduler would."""

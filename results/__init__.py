"""The vocabulary of results, which drills, predictions and certificates share."""

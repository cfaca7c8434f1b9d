"""From a run of pytest to its certificate; `certificate.pytest_plugin` calls these.

`scenarios` collects the results, `subject` describes what was tested, `writing` signs both, and `summary` prints them.
"""

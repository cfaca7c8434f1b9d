"""`haproof status`: whether the site works, what is broken, and what to type. Nothing is changed.

`glance` prints what a visitor gets. Then `command` runs all `checks`, `cause` derives the answer from their results,
and `output` prints it. One check is `trace`: it follows requests through `network`, `replicas`, `application` and
`database`, to the first layer that fails. `existing_site` does it for a site that haproof did not build.
"""

"""The site's files on the owner's NAS: their folder, its test, and the move there and back (docs/nas.md)."""

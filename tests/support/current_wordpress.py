"""The WordPress that `haproof init` names, which today's plugins need. The lab's images have earlier ones.

`python -m tests.support.current_wordpress` builds it, which needs a network.
"""

import re
from pathlib import Path

from lab.mirror.recipes.new_wordpress import create_recipe
from tests.support.live_ndb import build_recipe
from tests.support.owner_file import read_values

SERIES = re.findall(r":(\d+\.\d+)", read_values("seed")["wordpress.image"])[0]


def build_current_image() -> Path:
    """Return the files of the image `wordpress` with that release, which is in `usr/src/wordpress`."""
    return build_recipe(create_recipe(SERIES)) / "root"


if __name__ == "__main__":
    build_current_image()

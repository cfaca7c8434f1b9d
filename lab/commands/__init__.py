"""What the commands of `haproof lab` do; `haproof.commands.lab` declares them."""

#!/bin/sh
set -e
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
deb-systemd-helper enable kubelet.service
if [ -d /run/systemd/system ]; then systemctl start --no-block kubelet.service || true; fi

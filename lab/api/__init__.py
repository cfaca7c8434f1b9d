"""The emulated Proxmox VE API: translates requests to calls of `lab.pve`, and results to PVE's responses."""

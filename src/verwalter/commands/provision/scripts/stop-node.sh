#!/bin/sh -e
# Stops a node that leaves its cluster. cantal announces its departure through the tunnel, so the tunnel goes last.
systemctl disable --now verwalter caddy lithos cantal verwalter-network
ip link delete wg-apps 2> /dev/null || :

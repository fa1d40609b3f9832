mounts: {/srv/logs: omit, ./pages: code}

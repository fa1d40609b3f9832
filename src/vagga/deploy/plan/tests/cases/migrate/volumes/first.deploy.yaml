rules: "0.11"
mounts: {/srv/logs: omit, ./pages: code}

rules: "0.12"
mounts: {/srv/shop-logs: omit, ./pages: code, ./removed: data}

mounts: {/srv/shop-logs: omit, ./pages: code, ./removed: data}

mounts: {/srv/shop-data: data}

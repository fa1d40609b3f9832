mounts: {/app/public/: data}

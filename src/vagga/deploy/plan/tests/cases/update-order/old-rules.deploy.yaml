start-first: [files, proxy]

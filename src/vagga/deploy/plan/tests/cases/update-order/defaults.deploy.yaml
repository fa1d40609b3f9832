once: [single]

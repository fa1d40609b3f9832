jobs: [pushed migrate]

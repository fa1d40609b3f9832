services: {web: {user: "1000"}}

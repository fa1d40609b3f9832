rules: "0.12"

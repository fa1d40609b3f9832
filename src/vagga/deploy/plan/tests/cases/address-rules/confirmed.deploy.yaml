ignore: ["address-rules:proxy"]

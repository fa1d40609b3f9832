services:
  extra: { image: registry.example/extra, platform: linux/arm64 }

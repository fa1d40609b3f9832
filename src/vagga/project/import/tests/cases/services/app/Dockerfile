FROM registry.example/node AS development

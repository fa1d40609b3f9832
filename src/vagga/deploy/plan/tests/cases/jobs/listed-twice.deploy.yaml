jobs: [report]
setup-after-jobs: [report]

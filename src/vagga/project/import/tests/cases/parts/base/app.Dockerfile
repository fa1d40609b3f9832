FROM team/tools:1

ignore: [networks]

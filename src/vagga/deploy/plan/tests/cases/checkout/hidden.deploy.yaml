mounts: {.: checkout, ./media: data}

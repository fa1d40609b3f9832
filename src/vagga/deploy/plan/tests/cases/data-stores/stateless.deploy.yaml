data-stores: {php: true}

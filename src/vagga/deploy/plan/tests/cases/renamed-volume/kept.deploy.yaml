volume-names: {new: old}

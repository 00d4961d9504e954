"""Operations that need a directory to themselves: restore, vacuum and repair."""

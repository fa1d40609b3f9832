create table notes (text text, state text default 'new');

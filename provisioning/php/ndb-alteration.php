<?php
/** Adapts ALTER TABLE: applies its clauses to the table's definition, adapts that, and writes the difference. */

namespace Haproof\Ndb;

final class Alteration
{
    private Table $current;
    /** As the plugin means it, until `render` adapts it. */
    private Table $wanted;
    /** Each is SQL, or an array with a verb, a column, its position and its current definition. */
    private array $clauses = [];
    /** The new names of columns by their current names, in small letters. */
    private array $renamed = [];
    /** @var ForeignKey[] */
    private array $current_foreign_keys;

    /** `$definition` is what follows the name in the server's SHOW CREATE TABLE. */
    public function __construct(string $name, string $definition)
    {
        $this->current = parse_table($name, Tokens::parse($definition));
        $this->wanted = parse_table($name, Tokens::parse($definition));
        $this->wanted->checks = [];
        $this->current_foreign_keys = $this->wanted->foreign_keys;
        $this->remove_copies();
    }

    /** Undoes `index_copies`, so that the plugin can rename and drop what it has created. */
    private function remove_copies(): void
    {
        $copies = array_filter(array_map(fn($column) => find_copied_part($column), $this->wanted->columns));
        $this->wanted->columns = array_diff_key($this->wanted->columns, $copies);
        foreach ($this->wanted->keys as $key) {
            $key->parts = array_map(fn($part) => clone ($copies[strtolower($part->column)] ?? $part), $key->parts);
            if ($key->name === FORMER_PRIMARY_KEY && !$this->wanted->find_primary_key()) {
                $key->kind = $key->name = 'PRIMARY';
            }
        }
    }

    /** Applies one clause; throws UnknownSyntax. */
    public function apply(Tokens $clause): void
    {
        if ($clause->accept('ADD COLUMN', 'ADD')) {
            array_map([$this, 'add'], $clause->is_at_brackets() ? $clause->take_brackets() : [$clause]);
        } elseif ($clause->accept('MODIFY COLUMN', 'MODIFY')) {
            $this->change_column((clone $clause)->take_name(), $clause);
        } elseif ($clause->accept('CHANGE COLUMN', 'CHANGE')) {
            $this->change_column($clause->take_name(), $clause);
        } elseif ($clause->accept('RENAME COLUMN')) {
            $column = $this->require_column($clause->take_name());
            $clause->accept('TO');
            $renamed = clone $column;
            $renamed->name = $clause->take_name();
            $this->change_column($column->name, Tokens::parse($renamed->render()));
        } elseif ($clause->accept('RENAME INDEX', 'RENAME KEY')) {
            $keys = $this->find_keys($clause->take_name());
            $clause->accept('TO');
            array_walk($keys, fn($key) => $key->name = $clause->take_name());
        } elseif ($clause->accept('DROP')) {
            $this->drop($clause);
        } elseif (in_array($clause->peek(), ['ALTER', 'CONVERT'], true)) {
            $this->alter($clause);
        } elseif (!$clause->accept('ALGORITHM', 'LOCK')) { // NDB has other algorithms, and chooses the best one
            $this->clauses[] = replace_options($clause);
        }
    }

    private function require_column(string $name): Column
    {
        $column = $this->wanted->find_column($name);
        if (!$column) {
            throw new UnknownSyntax("no column $name");
        }
        return $column;
    }

    /** @return Key[] by their positions. MySQL names an index without a name after its first column, or its copy. */
    private function find_keys(string $name): array
    {
        $pattern = '/^' . preg_quote($name, '/') . '(_first_\d+)?$/i';
        return array_filter($this->wanted->keys, fn($key) => preg_match($pattern, $key->name));
    }

    private function add(Tokens $definition): void
    {
        if (in_array($definition->peek(), [...KEY_WORDS, ...CONSTRAINT_WORDS], true)) {
            add_definition($this->wanted, $definition);
            return;
        }
        if ($definition->peek() === 'PARTITION') {
            throw new UnknownSyntax('partitions');
        }
        $column = parse_column($this->wanted, $definition);
        if ($this->wanted->find_column($column->name)) {
            throw new UnknownSyntax("the column $column->name twice");
        }
        $this->wanted->columns[strtolower($column->name)] = $column;
        $this->clauses[] = ['ADD COLUMN', $column, $definition->take_rest(), null];
    }

    private function change_column(string $name, Tokens $definition): void
    {
        $former = $this->require_column($name);
        $column = parse_column($this->wanted, $definition);
        $columns = array_map(fn($other) => $other === $former ? $column : $other, array_values($this->wanted->columns));
        if (strcasecmp($name, $column->name)) {
            if ($this->wanted->find_column($column->name)) {
                throw new UnknownSyntax("the column $column->name twice");
            }
            $this->renamed[strtolower($name)] = strtolower($column->name);
        }
        $this->wanted->columns = array_change_key_case(array_column($columns, null, 'name'));
        foreach (array_merge(...array_column($this->wanted->keys, 'parts')) as $part) {
            $part->column = strcasecmp($part->column, $name) ? $part->column : $column->name;
        }
        $verb = 'CHANGE COLUMN ' . quote_name($former->name);
        $this->clauses[] = [$verb, $column, $definition->take_rest(), $this->current->find_column($name)];
    }

    private function drop(Tokens $clause): void
    {
        $original = 'DROP ' . (clone $clause)->take_rest();
        if ($kind = $clause->accept('PRIMARY KEY', 'INDEX', 'KEY')) {
            // It is no error if the index is missing: the rules may have left it out.
            $keys = $this->find_keys($kind === 'PRIMARY KEY' ? 'PRIMARY' : $clause->take_name());
            $this->wanted->keys = array_values(array_diff_key($this->wanted->keys, $keys));
            return;
        }
        if ($clause->accept('FOREIGN KEY', 'CONSTRAINT', 'CHECK', 'PARTITION')) {
            $name = $clause->take_name();
            $is_kept = fn($key) => strcasecmp($key->name, $name);
            $this->wanted->foreign_keys = array_filter($this->wanted->foreign_keys, $is_kept);
        } else {
            $clause->accept('COLUMN');
            $name = $this->require_column($clause->take_name())->name;
            unset($this->wanted->columns[strtolower($name)]);
            foreach ($this->wanted->keys as $key) {
                $key->parts = array_values(array_filter($key->parts, fn($part) => strcasecmp($part->column, $name)));
            }
            $this->wanted->keys = array_values(array_filter($this->wanted->keys, fn($key) => $key->parts));
        }
        $this->clauses[] = $original;
    }

    private function alter(Tokens $clause): void
    {
        $original = (clone $clause)->take_rest();
        if ($clause->accept('CONVERT TO CHARACTER SET', 'CONVERT TO CHARSET')) {
            [$this->wanted->charset, $this->wanted->collation] = [take_word($clause), ''];
            accept_option($this->wanted, $clause);
            foreach ($this->wanted->columns as $column) {
                $column->charset = $column->collation = '';
            }
        } elseif ($clause->accept('ALTER COLUMN', 'ALTER')) {
            $column = $this->wanted->find_column($clause->take_name());
            if ($column && $column->is_blob() && $clause->accept('SET DEFAULT')) { // which MySQL refuses for a text
                $column->default = take_value($clause);
                $this->clauses[] = ['MODIFY COLUMN', $column, '', $this->current->find_column($column->name)];
                return;
            }
        }
        $this->clauses[] = $original;
    }

    /**
     * The adapted clauses; none if the table is as wanted.
     *
     * @param callable $has_longer_value gets a current text column, and the string column that would replace it
     * @return string[]
     */
    public function render(Findings $findings, callable $has_longer_value): array
    {
        $this->keep_long_texts($findings, $has_longer_value);
        $this->replace_added_primary_key();
        $declared = array_map(fn($column) => $column->render(), $this->wanted->columns);
        // These fail: plugins learn from the error that they must search in another way.
        $refused = array_filter($this->wanted->keys, fn($key) => in_array($key->kind, ['FULLTEXT', 'SPATIAL'], true));
        adapt_table($this->wanted, $findings);
        $added_foreign_keys = array_filter(
            $this->wanted->foreign_keys,
            fn($key) => !in_array($key, $this->current_foreign_keys, true),
        );
        return [
            ...$this->render_columns($declared),
            ...$this->render_copies(),
            ...$this->render_keys(),
            ...array_map(fn($key) => "ADD {$key->render()}", [...$refused, ...$added_foreign_keys]),
            ...array_map(fn($check) => "ADD $check", $this->wanted->checks),
        ];
    }

    /** A text may have been a varchar for the plugin, and have longer values by now. */
    private function keep_long_texts(Findings $findings, callable $has_longer_value): void
    {
        foreach (array_filter($this->clauses, 'is_array') as [, $column, , $current]) {
            $is_string = in_array($column->type, ['varchar', 'varbinary'], true);
            if ($is_string && $current && $current->is_blob() && $has_longer_value($current, $column)) {
                [$column->type, $column->arguments] = [$current->type, ''];
                $findings->remarks[] = "keep $column->name of {$this->wanted->name} as text: it has longer values";
            }
        }
    }

    /** Undoes `require_primary_key` if the plugin adds a primary key of its own. */
    private function replace_added_primary_key(): void
    {
        $list_columns = fn($kind) => array_map(
            fn($key) => $key->list_columns(),
            array_filter($this->wanted->keys, fn($key) => $key->kind === $kind),
        );
        $primary = $list_columns('PRIMARY');
        if (count($primary) > 1 && in_array(reset($primary), $list_columns('UNIQUE'), true)) {
            array_splice($this->wanted->keys, key($primary), 1);
        }
    }

    /** @param string[] $declared the definitions of the columns before the rules changed them */
    private function render_columns(array $declared): array
    {
        $clauses = [];
        foreach ($this->clauses as $clause) {
            if (is_string($clause)) {
                $clauses[] = $clause;
                continue;
            }
            [$verb, $column, $position, $current] = $clause;
            unset($declared[strtolower($column->name)]);
            if ($position || !$current || !$column->is_blob() || !$this->is_same_column($current, $column)) {
                $clauses[] = join_words($verb, $column->render(), $position);
            }
        }
        foreach ($declared as $name => $definition) {
            if ($this->wanted->columns[$name]->render() !== $definition) {
                $clauses[] = "MODIFY COLUMN {$this->wanted->columns[$name]->render()}";
            }
        }
        return array_filter($clauses, 'strlen');
    }

    /** Compares a column as the server spells it with one as a plugin or a rule does. */
    private function is_same_column(Column $current, Column $wanted): bool
    {
        $normalize = function (Table $table, Column $column): string {
            $normal = clone $column;
            $normal->charset = $table->find_charset($column);
            $normal->collation = $column->collation ?: ($column->charset ? '' : $table->collation);
            $normal->default = preg_replace(['/^NULL$/i', "/^\\(_\\w+'/"], ['', "('"], $column->default);
            return $normal->render();
        };
        return $normalize($this->current, $current) === $normalize($this->wanted, $wanted);
    }

    private function render_copies(): array
    {
        $list_copies = fn($table) => array_filter($table->columns, fn($column) => find_copied_part($column));
        [$current, $wanted, $clauses] = [$list_copies($this->current), $list_copies($this->wanted), []];
        foreach (array_diff_key($current, $wanted) as $copy) {
            $clauses[] = 'DROP COLUMN ' . quote_name($copy->name);
        }
        foreach ($wanted as $name => $copy) {
            if (!isset($current[$name])) {
                $clauses[] = "ADD COLUMN {$copy->render()}";
            } elseif (!$this->is_same_column($current[$name], $copy)) {
                $clauses[] = "MODIFY COLUMN {$copy->render()}";
            }
        }
        return $clauses;
    }

    private function render_keys(): array
    {
        [$unwanted, $added] = [$this->current->keys, []];
        foreach ($this->wanted->keys as $key) {
            $same = array_filter($this->current->keys, fn($current) => $this->is_same_key($current, $key));
            $unwanted = array_diff_key($unwanted, $same);
            if (!$same) {
                $added[] = "ADD {$key->render()}";
            }
        }
        return [...array_map(fn($key) => 'DROP KEY ' . quote_name($key->name), $unwanted), ...$added];
    }

    /** Lengths do not count: NDB indexes whole columns. MySQL renames the columns in an index by itself. */
    private function is_same_key(Key $current, Key $wanted): bool
    {
        $columns = array_map(fn($name) => $this->renamed[$name] ?? $name, $current->list_columns());
        return $current->kind === $wanted->kind
            && $columns === $wanted->list_columns()
            && ($wanted->name === '' || !strcasecmp($current->name, $wanted->name));
    }
}

/** Reads all tokens, and returns them with NDB as the engine and without the options for the files of others. */
function replace_options(Tokens $tokens): string
{
    $sql = '';
    while (!in_array($tokens->peek(), ['', 'SELECT', 'RENAME', 'ORDER'], true)) {
        if ($option = $tokens->accept('ENGINE', 'ROW_FORMAT', 'KEY_BLOCK_SIZE')) {
            take_word($tokens);
            $sql .= $option === 'ENGINE' ? ' ENGINE=' . ENGINE : '';
        } else {
            $sql .= $tokens->take_with_space();
        }
    }
    return trim("$sql {$tokens->take_rest()}");
}

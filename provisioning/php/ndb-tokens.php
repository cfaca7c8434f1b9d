<?php
/** Reads a statement word by word. A pair of brackets with its content is one token. */

namespace Haproof\Ndb;

/** A statement that these files cannot read. */
final class UnknownSyntax extends \Exception
{
}

function quote_name(string $name): string
{
    return '`' . str_replace('`', '``', $name) . '`';
}

/** The tokens of a statement that are not read yet. All methods throw UnknownSyntax. */
final class Tokens
{
    // MySQL runs what is in a comment that starts with a version. Six digits are a version of MariaDB.
    private const PATTERN = <<<'REGEX'
        ~(\s++|/\*!(?!\d{6})\d*+|\*/|--(?=\s|$)[^\n]*+|\#[^\n]*+|/\*.*?\*/)
        |(?:_\w++|[bxn])?(?:'(?:[^'\\]++|\\.|'')*+'|"(?:[^"\\]++|\\.|"")*+")
        |`(?:[^`]++|``)*+`
        |[-+]?\d*\.?\d+(?:e[-+]?\d+)?(?![\w$])
        |@*+[\w$\x80-\xff]++
        |.~six
        REGEX;

    /** @var string[] the last token first; each starts with a space if one was before it */
    private array $reversed;

    private function __construct(array $tokens)
    {
        $this->reversed = array_reverse($tokens);
    }

    public static function parse(string $sql): self
    {
        if (preg_match_all(self::PATTERN, $sql, $matches) === false) {
            throw new UnknownSyntax('a string that is too long');
        }
        [$tokens, $token, $depth] = [[], '', 0];
        foreach ($matches[0] as $position => $text) {
            $is_space = $matches[1][$position] !== '';
            $token .= $is_space ? ' ' : $text;
            $depth += ($text === '(') - ($text === ')');
            if ($depth === 0 && !$is_space) {
                [$tokens[], $token] = [$token, ''];
            }
        }
        if ($depth) {
            throw new UnknownSyntax('brackets that do not match');
        }
        while ($tokens && ltrim(end($tokens)) === ';') {
            array_pop($tokens);
        }
        if (in_array(';', array_map('ltrim', $tokens), true)) {
            throw new UnknownSyntax('several statements');
        }
        return new self($tokens);
    }

    /** The next token in capitals; empty at the end. */
    public function peek(): string
    {
        return $this->reversed ? strtoupper(ltrim(end($this->reversed))) : '';
    }

    public function is_empty(): bool
    {
        return !$this->reversed;
    }

    public function is_at_brackets(): bool
    {
        return substr($this->peek(), 0, 1) === '(';
    }

    public function take(): string
    {
        return ltrim($this->take_with_space());
    }

    public function take_with_space(): string
    {
        if (!$this->reversed) {
            throw new UnknownSyntax('an incomplete statement');
        }
        return array_pop($this->reversed);
    }

    /** Reads all tokens, and returns them as they were written. */
    public function take_rest(): string
    {
        [$rest, $this->reversed] = [implode('', array_reverse($this->reversed)), []];
        return ltrim($rest);
    }

    /** Reads and returns the first of the phrases that follows; empty if none does. */
    public function accept(string ...$phrases): string
    {
        foreach ($phrases as $phrase) {
            $words = explode(' ', $phrase);
            $next = array_reverse(array_slice($this->reversed, -count($words)));
            if (array_map(fn($token) => strtoupper(ltrim($token)), $next) === $words) {
                array_splice($this->reversed, -count($words));
                return $phrase;
            }
        }
        return '';
    }

    /** Reads an identifier, and removes its quotes. */
    public function take_name(): string
    {
        $token = $this->take();
        $quote = $token[0];
        return strpos('`"\'', $quote) === false ? $token : str_replace($quote . $quote, $quote, substr($token, 1, -1));
    }

    /** Reads the name of a table, which may have a database; returns it as SQL, and without the database. */
    public function take_table_name(): array
    {
        $names = [$this->take_name()];
        if ($this->accept('.')) {
            $names[] = $this->take_name();
        }
        return [implode('.', array_map(fn($name) => quote_name($name), $names)), end($names)];
    }

    /** @return self[] the items of the list in the brackets that follow */
    public function take_brackets(): array
    {
        if (!$this->is_at_brackets()) {
            throw new UnknownSyntax('no brackets where a list is expected');
        }
        return self::parse(substr($this->take(), 1, -1))->take_list();
    }

    /** @return self[] all tokens, as the items between the commas */
    public function take_list(): array
    {
        [$items, $position] = [[], 0];
        while ($this->reversed) {
            if ($this->accept(',')) {
                $position++;
            } else {
                $items[$position][] = $this->take_with_space();
            }
        }
        return array_map(fn($item) => new self($item), array_values($items));
    }
}

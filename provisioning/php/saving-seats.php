<?php
/** Keeps half of a replica's processes for readers while writers wait for a disk that stalls. */

namespace Haproof\Saving;

use function Haproof\setting;

/** The right to wait for long: a lock on a file of the replica, which ends with this object or with its process. */
final class Seat
{
    public const PATIENCE_S = 3; // without a seat; less than the timeout of the readiness probe

    private $file = null;

    /** Whether the request may go on waiting. Takes the first free seat when it needs one. */
    public function allows(float $waited_s): bool
    {
        if ($this->file || $waited_s < self::PATIENCE_S || PHP_SAPI === 'cli') {
            return true;
        }
        for ($number = 0; $number < self::count_seats(); $number++) {
            $file = @fopen(self::get_path($number), 'c');
            if ($file && flock($file, LOCK_EX | LOCK_NB)) {
                $this->file = $file;
                return true;
            }
        }
        return false;
    }

    /** Whether half of the seats are taken. The others are for the requests that have begun meanwhile. */
    public static function are_scarce(): bool
    {
        $file = @fopen(self::get_path(intdiv(self::count_seats(), 2)), 'r');
        return $file && !flock($file, LOCK_SH | LOCK_NB);
    }

    private static function count_seats(): int
    {
        return intdiv(setting('processes'), 2);
    }

    private static function get_path(int $number): string
    {
        return sys_get_temp_dir() . "/haproof-seat-$number";
    }
}

<?php
/**
 * Visitors change replicas with each request, so PHP's sessions are in the database.
 *
 * PHP runs this before each script (sessions.ini). wp-config.php runs it too, because a plugin may replace the setting.
 * Nothing else is loaded until a session starts.
 */

namespace Haproof\Sessions;

/**
 * PHP's handler. A plugin can replace it, and PHP 8.2 then keeps those optional methods that the plugin's functions
 * lack. So it has no `updateTimestamp`, and PHP always calls `write`.
 */
final class Handler implements \SessionHandlerInterface
{
    private ?Store $store = null; // while a session is open

    public function open($path, $name): bool
    {
        require_once __DIR__ . '/sessions-store.php';
        $this->store = new Store($path);
        return true;
    }

    /** For `session.use_strict_mode`, and for new ids. For a plugin's handler, it answers as PHP does without it. */
    public function validateId($id): bool
    {
        return $this->store ? $this->store->has($id) : $id === session_id();
    }

    public function read($id): string|false
    {
        return $this->store->read($id);
    }

    public function write($id, $data): bool
    {
        return $this->store->write($data);
    }

    public function destroy($id): bool
    {
        return $this->store->destroy($id);
    }

    public function gc($lifetime_s): int|false
    {
        return $this->store->delete_expired($lifetime_s);
    }

    public function close(): bool
    {
        $this->store?->release();
        $this->store = null;
        return true;
    }

    /** PHP writes a session only after the response has left. Destructors run before that. */
    public function __destruct()
    {
        $this->store?->write_early();
    }
}

// Without sessions.ini, this is no replica but the test of a backup, whose one server can use its own files.
if (get_cfg_var('session.save_path') === '/var/www/html/.haproof-sessions' && !headers_sent()) {
    if (ini_get('session.save_handler') === 'files') { // .htaccess may name another one
        session_abort(); // of `session.auto_start`
        session_set_save_handler(new Handler(), false);
        ini_get('session.auto_start') && session_start();
    }
}

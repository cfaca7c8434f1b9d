<?php
/** Adds Vary to a page for which WordPress or WooCommerce has asked what its visitor is. Neither says so itself. */

namespace Haproof\PageCache;

use function Haproof\add_hook;

const DEVICE = 'X-Haproof-Vary-Device'; // a phone or not; visitors get Vary: User-Agent
const GEOLOCATION_FILTERS = ['woocommerce_geolocate_ip', 'woocommerce_get_geolocation'];

final class Variants
{
    /** @var array<string, true> */
    private array $headers = [];

    public static function watch(): self
    {
        $variants = new self();
        add_hook('wp_is_mobile', [$variants, 'note_device']);
        add_hook('woocommerce_geolocate_ip', [$variants, 'note_location'], 10, 2);
        return $variants;
    }

    public function note_device($is_mobile)
    {
        $this->headers[DEVICE] = true;
        return $is_mobile;
    }

    /** WC_Geolocation::geolocate_ip() looks an address up if its caller names one, or if no header has the country. */
    public function note_location($country, $address = '')
    {
        $this->headers['CF-IPCountry'] = true;
        if ($address || empty($_SERVER['HTTP_CF_IPCOUNTRY']) || $this->has_other_locator()) {
            $this->headers['X-Forwarded-For'] = true;
        }
        return $country;
    }

    /** WooCommerce's own database leaves the country of a header as it is. A plugin may go by the address. */
    private function has_other_locator(): bool
    {
        foreach (GEOLOCATION_FILTERS as $filter) {
            foreach (array_merge(...$GLOBALS['wp_filter'][$filter]->callbacks ?? []) as ['function' => $callback]) {
                $owner = is_array($callback) ? $callback[0] : null;
                if ($owner !== $this && !$owner instanceof \WC_Integration_MaxMind_Geolocation) {
                    return true;
                }
            }
        }
        return false;
    }

    /** When the page is complete: until then, a plugin may replace the header. */
    public function send(): void
    {
        if ($this->headers) {
            header('Vary: ' . implode(', ', array_keys($this->headers)), false);
        }
    }
}

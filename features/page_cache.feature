@site @P3
Feature: The page cache
  P3: a page cache keeps the site available, and is correct before it is fast. Most scenarios repeat a public report of
  a cache that showed one person's page to another, kept a withdrawn one, or hid an outage. Targets without a page cache
  do not have these scenarios.

  Background:
    Given page caches that store the front page

  Rule: The owner knows which pages outlast an outage

    @acceptance
    Scenario: The site's own pages are cached
      When a reader opens a sample of the site's pages
      And the shop's prices are compared between countries
      Then some of them are cached, and a warning says why the others are not

  Rule: Nothing personal is stored

    # https://github.com/EasyEngine/easyengine/pull/745
    @acceptance
    Scenario: Shoppers do not share their carts
      Given an editor who is logged in at the virtual address
      And two shoppers with different carts
      Then the shoppers, the editor and a reader use every cache at once, and none sees anything of another

    # https://github.com/keycdn/cache-enabler/issues/312
    @acceptance
    Scenario: Readers get no toolbar after an editor's visit
      Given an editor who is logged in at the virtual address
      When the editor is the first to open a page through each cache
      Then readers get that page from each cache without the toolbar

    # https://github.com/WordOps/WordOps/pull/548
    @acceptance
    Scenario: A draft stays forbidden after an authenticated read
      Given an editor who is logged in at the virtual address
      When the editor reads a new draft over REST through each cache
      Then each cache refuses the same requests without a login

    # https://github.com/tlovett1/simple-cache/issues/72
    @disruptive
    Scenario: A post that one reader has unlocked stays locked for others
      Given an editor who is logged in at the virtual address
      And a post with a password
      When one reader unlocks it through each cache
      Then another reader gets the form from each cache

  Rule: A stored page is made from the cache's key alone

    @acceptance
    Scenario: A stored page says nothing about its first visitor
      Given a page that shows what WordPress knows of its visitor
      When a visitor with unusual headers is the first to open it through each cache
      Then the stored page has neither those headers nor the address of a visitor or of the LAN

    @acceptance
    Scenario: A page that differs by country and device fits each visitor
      Given a page that shows what WordPress knows of its visitor
      Then phones and desktops of two countries each get their own version of it from each cache

    @acceptance
    Scenario: A file for the office reaches only the office
      Given a file that .htaccess opens only to the office
      Then the office gets the file from each cache, and an outsider after it does not

  Rule: Cached pages hide neither a change nor an outage

    # https://github.com/roots/trellis/issues/1551
    @disruptive
    Scenario: A withdrawn post leaves every cache
      Given an editor who is logged in at the virtual address
      And a published post that each cache has stored, also in the feed
      When the editor withdraws it
      Then after 20 s each cache has no such page, and its feed omits the post

    # https://github.com/mosamlife/wpmgr/issues/291
    @disruptive @long
    Scenario: Without the database, readers get pages and status reports the failure
      When readers and status look at the site while the whole database is without power
      Then each cache has served the cached front page
      And status has reported that the site is down
